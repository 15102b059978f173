"""The parts of `mobula.sweeps`."""
