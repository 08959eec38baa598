"""Workloads for the recipes of the client: elections, mirrors and queues."""
