"""The processes that a pipeline starts. `mobula.data` has the public names."""
