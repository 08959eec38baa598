"""The histories and test vectors of other projects. They keep their own licences, and are not in this repository.

`sources` names the repositories, `__main__` clones them, and `verdicts` reads what their tests expect. `cases` finds
the files for a test, and counts the cases that lack theirs.
"""
