"""The implementation of `mobula.streams`."""
