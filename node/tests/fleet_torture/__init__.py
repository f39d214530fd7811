"""Tortures a site of three nodes and its robots. See docs/internals/torture.md."""
