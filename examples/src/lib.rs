//! Examples for odgm. Each is a single file next to this directory, and is run by a test in `tests/it`.
