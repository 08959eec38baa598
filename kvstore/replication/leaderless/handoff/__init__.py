"""Hinted handoff: keeps writes for replicas that are down and delivers them later.

`coordinator` is the coordinator's side; `hint_store` holds the hints on a fallback node.
"""
