"""Actors that a program in Rust starts as child processes. `mobula.process` has their public names."""
