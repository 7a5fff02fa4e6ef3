"""The parts of bench/scale. `steps` has the order of a run."""
