"""Files of any size, stored as a manifest and chunks. The Rust client follows the same steps."""
