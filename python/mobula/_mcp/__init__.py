"""The parts of `mobula.mcp`."""
