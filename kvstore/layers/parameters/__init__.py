"""A parameter server: `parameters` has the arrays to which workers add, and `blocks` divides an array into keys."""
