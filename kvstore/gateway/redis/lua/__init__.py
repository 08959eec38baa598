"""Runs Lua 5.1 scripts outside of the node's process.

A pattern match or a fault in Lua's C code cannot be interrupted, so scripts run in child processes that can be killed.
`pool` starts them and exchanges messages with them, `worker` is their program, and `sandbox.lua` builds the environment
of a script. Every run has a new Lua state.
"""
