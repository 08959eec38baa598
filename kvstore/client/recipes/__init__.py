"""Recipes: building blocks for applications, written on the public calls of the client."""
