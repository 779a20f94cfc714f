"""The connections of a client. Both clients use them through the engine."""
