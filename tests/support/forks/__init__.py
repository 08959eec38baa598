"""Forks nodes and commands from servers that have imported kvstore already, because imports are most of a start.

    servers.py   starts the servers, and returns the command line that stands in for `kvstore`
    server.py    the program of a server
    request.py   asks a server for a process; as a program, it is the stand-in

A forked process has its own arguments, environment, folder and standard streams. It has the namespaces, the user and
the limits of the server. A test of the start itself, or of imports, must therefore run `sys.executable`.
"""
