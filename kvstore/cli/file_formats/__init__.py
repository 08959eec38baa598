"""The files that import reads and export writes.

pairs.py           what all readers yield: keys with values and expiry, lines that cannot be read, notes
columns.py         which columns are key, value and expiry, and the choices if that is not evident
extensions.py      what the name of a file says about its format
expiry.py          the names and forms of an expiry
reading.py         detects the format of a file by its name and content, and chooses the reader
streams.py         decompresses a file and converts its encoding to UTF-8
json_pairs.py      reads JSON of any layout, also the exports of redis-dump, etcd, Consul, MongoDB and DynamoDB
json_scanner.py    splits a stream into JSON values
json_wrappers.py   recognises objects around a list of documents, and answers with further pages
csv_pairs.py       reads CSV, TSV and the output of `redis-cli --csv`
sqlite_pairs.py    reads SQLite databases and their SQL
parquet.py         reads and writes Parquet
redis_commands.py  executes commands of Redis, and converts its keys to pairs
redis_dump.py      decodes the dumps of Redis
redis_checksum.py  computes their checksum
"""
