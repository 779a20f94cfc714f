"""The Django application of the tests. Its settings come from the environment."""
