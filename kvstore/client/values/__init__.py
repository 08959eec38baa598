"""Values and results, as the application gets them.

`codecs`                         convert values to bytes and back
`round_trip`, `pydantic_models`  check that a typed value reads back unchanged; let the codecs handle pydantic
`crdt_rows`                      decodes and updates stored CRDT states
`records`, `results`             the results of data calls; those of administration, and events
`added_siblings`                 logs the first plain put that has added a sibling
"""
