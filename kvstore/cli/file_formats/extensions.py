"""What the name of a file says about its format, for export and import alike."""

FORMAT_BY_EXTENSION = {
    "csv": "csv",
    "tsv": "tsv",
    "tab": "tsv",
    "json": "json",
    "jsonl": "jsonl",
    "ndjson": "jsonl",
    "parquet": "parquet",
}
COMPRESSION_BY_EXTENSION = {"gz": "gzip", "zst": "zstd", "zstd": "zstd"}


def compression_of(name: str) -> str | None:
    return COMPRESSION_BY_EXTENSION.get(_extension_of(name))


def format_of(name: str) -> str | None:
    """
    >>> format_of("all.CSV.gz"), format_of("all.ndjson"), format_of("all.txt"), format_of("csv")
    ('csv', 'jsonl', None, None)
    """
    uncompressed = name.rpartition(".")[0] if compression_of(name) else name
    return FORMAT_BY_EXTENSION.get(_extension_of(uncompressed))


def _extension_of(name: str) -> str:
    _, dot, extension = name.rpartition(".")
    return extension.lower() if dot else ""
