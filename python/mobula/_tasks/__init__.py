"""Tasks, actors and objects for Python programs. The public names are those of `mobula` itself."""
