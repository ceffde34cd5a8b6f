"""kuiper setup: build environments on the hosts of a spec, and copy its data."""

from kuiper.cli.options import Arguments, AsJson, Multirun, Override, Quiet, Servers, SpecFile, Verbose, Workers
from kuiper.display.output import note, print_json
from kuiper.display.wrapping import say


def setup(
    path: SpecFile,
    override: Override = [],  # noqa: B006 - Typer copies it
    servers: Servers = None,
    workers: Workers = None,
    as_json: AsJson = False,
    quiet: Quiet = False,
    verbose: Verbose = False,
    arguments: Arguments = None,
    multirun: Multirun = False,
) -> None:
    """Install Python packages on every host, and copy data.

    Each host gets a virtual environment with this machine's versions, the PyTorch build for its GPU driver, and the
    spec's `requirements`. The folders in `data` are copied. It is safe to interrupt the command and to repeat it.
    """
    from kuiper.cluster.commands.setup import setup as set_up
    from kuiper.config.load import load
    from kuiper.display.progress import progress

    spec = load(path, override, servers=servers, workers=workers, arguments=arguments or (), multirun=multirun)
    with progress(hidden=quiet or as_json) as display:
        hosts = set_up(spec, display)
    if as_json:
        print_json(hosts)
        return
    width = max(len(host["host"]) for host in hosts)
    for host in hosts:
        say(f"{host['host']:<{width}}  Python {host['python']}  torch {host['torch'] or '-'}  {host['executable']}")
    if not quiet:
        note(f"every host is set up: `kuiper submit {path}`")
