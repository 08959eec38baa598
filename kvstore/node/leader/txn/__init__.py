"""Transactions in leader mode."""
