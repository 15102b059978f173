"""Runs the suites of `benches/rivals`, and turns their output into the tables and charts of the manual."""
