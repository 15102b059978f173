"""Trials of the installed package on real GPUs. Each compares its result with that of plain PyTorch."""
