"""The agent: the program that runs on a host. It needs Linux, Python 3.8 or newer, and only the standard library.

On a Mac it also runs the submitter's local jobs, with a process table that the submitter supplies (see processes.py).

The folder is one program, `python -I FOLDER COMMAND WORD...`, and its files import each other relatively. What it
starts keeps running when the connection is lost. On hosts its package is named `remote`.
protocol.py lists the commands, their orders and their answers.
"""
