"""`node salvage`: turns damaged data directories into a backup, which `cluster restore` brings back.

`command.py` copies the intact rows of each directory (`server/storage/salvage.py`), and prints the advice. `disks.py`
combines the copies into the backup. `key_files.py` also writes the keys as files for `kvstore import`.
"""
