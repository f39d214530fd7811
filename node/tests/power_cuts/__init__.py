"""Cuts the power of real nodes on real file systems, and checks what they recover. See docs/internals/torture.md.

In reading order:

- `host`: what the test needs from this machine.
- `disk`, with `volatile_disk.c`: a file system on a disk that loses its write cache.
- `machines`: nodes on such disks.
- `model`: what the clients write, and what was acknowledged.
- `load`: the clients.
- `checks`: the comparison of recovered nodes with the model.
- `schedule`: when the power fails, and what survives.
- `trial`: a series of cuts on one set of disks.
"""
