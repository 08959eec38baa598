"""What an index of documents has for one document. The layer computes it with a leader, and each replica without one.

`entry_pages`   the request for the entries that a replica derives
`index_format`  an index, and the entries that it has for a document
`index_terms`   the stored form of a value in an entry
`paths`         a path through a document
"""
