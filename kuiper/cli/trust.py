"""kuiper trust: show the keys of hosts, and accept new ones."""

import sys
from typing import Annotated

import typer

from kuiper.cli.options import Arguments, AsJson, Multirun, Override, Quiet, Servers, SpecFile, Verbose, Workers
from kuiper.display.output import fail, print_json
from kuiper.display.wrapping import say
from kuiper.errors import HostError


def trust(
    path: SpecFile,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Accept new keys without asking.")] = False,
    override: Override = [],  # noqa: B006 - Typer copies it
    servers: Servers = None,
    workers: Workers = None,
    as_json: AsJson = False,
    quiet: Quiet = False,
    verbose: Verbose = False,
    arguments: Arguments = None,
    multirun: Multirun = False,
) -> None:
    """Review and accept the SSH host keys of a spec's hosts.

    Accepted keys are added to kuiper's known_hosts file. A changed or revoked key is refused: find out why it changed,
    then remove the old key by hand. Hosts behind a jump host are contacted once the jump host is trusted.
    """
    from kuiper.cluster.commands.trust import PresentedKey, accept, presented_by_all
    from kuiper.config.load import load

    spec = load(path, override, servers=servers, workers=workers, arguments=arguments or (), multirun=multirun)
    told: dict[PresentedKey, bool] = {}  # key -> whether it was accepted
    while True:
        found, failures, behind = presented_by_all(spec)
        # what was accepted a moment ago is known now
        found = [one for one in found if (one.entry, one.key) not in {(old.entry, old.key) for old in told}]
        if not as_json and not quiet:
            for one in found:
                say(f"{one.entry:<28} {one.fingerprint}  {TEXT[one.known]}")
        new = [one for one in found if one.known == "no"]
        accepted = yes or (bool(new) and sys.stdin.isatty() and typer.confirm(f"accept {len(new)} new keys?"))
        for one in new if accepted else ():
            accept(one)
        told |= {one: accepted and one in new for one in found}
        if not (behind and new and accepted):
            break
    refused = [one for one in told if one.known == "no" and not told[one]]
    if as_json:
        print_json(
            [
                {
                    "host": one.host,
                    "entry": one.entry,
                    "fingerprint": one.fingerprint,
                    "known": one.known,
                    "accepted": done,
                }
                for one, done in told.items()
            ]
        )
    for known, wrong, remedy in WRONG:
        failures += [
            HostError(f"the key of {one.entry} {wrong}: {one.where}", remedy) for one in told if one.known == known
        ]
    if behind:
        failures.append(
            HostError(
                f"{', '.join(behind)}: not asked, because their jump host is not trusted yet",
                "trust the jump host first, then ask again",
            )
        )
    if refused:
        remedy = "compare the fingerprints with what the hosts' owners say, then use --yes"
        failures.append(HostError(f"nothing was accepted: {len(refused)} keys are not trusted", remedy))
    if failures:
        remedies = dict.fromkeys(filter(None, (one.remedy for one in failures)))
        fail(HostError("\n".join(one.message for one in failures), "; ".join(remedies)), as_json)


WRONG = (
    (
        "changed",
        "is not the one on record",
        "find out why; if it is right, remove the old key from that file and ask again",
    ),
    ("revoked", "is revoked", "ask who runs that host"),
)
TEXT = {"yes": "known", "no": "new", "changed": "CHANGED: another one is on record", "revoked": "REVOKED"}
