"""Classes as HTTP services. `mobula.serving` has the public names."""
