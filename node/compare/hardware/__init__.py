"""Emulates slow disks and a network with latency below the system calls, so that they affect all programs alike."""
