"""Workloads for the layers of the client: elections, mirrors and queues."""
