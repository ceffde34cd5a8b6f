"""Host files: one host a line, instead of ps_ip or worker_ips.

    # comments and empty lines are skipped
    node1                 one process
    node2:4               four
    node2 slots=4         four, as in a host file of Open MPI or DeepSpeed; `max_slots` counts only without `slots`
    node3:[2,2]           two on each of two GPUs
    [node4]:2222          the port of its sshd, written as in known_hosts
    [node4]:2222:4        and four processes
    fd00::2               an IPv6 address; [fd00::2]:22:4 for four processes

A host on several lines has that many times its processes, as in a list of the cores of a cluster's scheduler.
"""

import re
from pathlib import Path
from typing import Any

from kuiper.files.messages import FileError
from kuiper.files.text import decode, open_bytes, refuse_fence
from kuiper.spec.hostnames import BadHost, is_ipv6, split
from kuiper.spec.schema import InvalidSpec, Problem, shown
from kuiper.spec.source import MAX_BYTES

PORT = re.compile(r"\[([^][]+)\]:(\d{1,5})(?::(.*))?")
SLOTS = re.compile(r"([\w.-]+)(?:\s+slots\s*=|\s*:)\s*(\d+)")
MAX_SLOTS = re.compile(r"\s+max[_-]slots\s*=\s*(\d+)(?!\S)")
COUNT = re.compile(r"\d{1,18}")
MIN_USER_PORT = 1024


def read(path: Path) -> tuple[list[tuple[Any, str]], bytes]:
    """Return the entries of a host file, as in worker_ips, each with its location, "hosts:3"; and its bytes.

    Raises:
        InvalidSpec: it cannot be read, has no host, or has lines that name none.
    """
    try:
        with open_bytes(path) as file:
            content = file.read(MAX_BYTES + 1)
        if len(content) > MAX_BYTES:
            raise FileError(path, f"has more than {MAX_BYTES} bytes", "write one host per line")
        text = decode(content, path)
        refuse_fence(text, path)
    except FileError as error:
        raise InvalidSpec([Problem(error.location, "", error.problem, error.remedy)]) from None
    entries, problems = [], []
    for number, line in enumerate(text.splitlines(), start=1):
        words = line.partition("#")[0].strip().rstrip(",;").rstrip()
        if not words:
            continue
        if most := MAX_SLOTS.search(words):
            rest = words.replace(most[0], "", 1)
            words = rest if SLOTS.fullmatch(rest) else f"{rest} slots={most[1]}"
        if slots := SLOTS.fullmatch(words):
            words = f"{slots[1]}:{slots[2]}"
        location = f"{path}:{number}"
        message, remedy = problem_of(words)
        if most and slots and float(slots[2]) > float(most[1]):
            message, remedy = f"which is more than its max_slots of {most[1]}", "lower slots, or raise max_slots"
        if message:
            problems.append(Problem(location, "", f"is {shown(words)}, {message}", remedy))
        entries.append((entry_of(words), location))
    if not entries:
        problems.append(Problem(str(path), "", "names no host", "write one a line: host, or host:n"))
    if problems:
        raise InvalidSpec(problems)
    return entries, content


def problem_of(words: str) -> tuple[str, str]:
    """Return the problem of a line and a remedy; ("", "") where the checks of worker_ips decide."""
    count, with_port = words.rpartition(":")[2], PORT.fullmatch(words)
    if re.search(r"\s", words) or ("," in words and "[" not in words):
        return "which is more than one word", "write one host a line: host, host:n or [host]:port"
    if with_port and "@" not in words:
        host, port, processes = with_port.groups()
        if is_ipv6(host) and processes is None and port != "22" and int(port) < MIN_USER_PORT:
            return "and what stands behind the brackets is the port of sshd", f"for processes, write [{host}]:22:{port}"
        return "", ""
    try:
        split(words)
    except BadHost as error:
        return str(error), error.remedy
    if COUNT.fullmatch(count) and int(count) >= MIN_USER_PORT and not words.startswith("["):
        return (
            "and what stands behind the colon is a number of processes",
            f"write {words.partition(':')[0]}; kuiper finds its ports itself. [host]:port is sshd's",
        )
    return "", ""


def entry_of(words: str) -> Any:
    found = PORT.fullmatch(words)
    if not found:
        return words
    host, port, count = found.groups()
    entry: dict[str, Any] = {"host": host, "port": int(port)}
    if count is not None:
        entry["processes"] = int(count) if COUNT.fullmatch(count) else count
    return entry
