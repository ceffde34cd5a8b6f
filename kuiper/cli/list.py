"""kuiper list: show the jobs on record."""

from __future__ import annotations

from kuiper.display.output import COLOURS, age, console, job_json, marks_text, mode, note, print_json, score_text, short

LIMIT = 20
NARROW = 100


def list_jobs(limit: int = LIMIT, every: bool = False, as_json: bool = False, quiet: bool = False) -> None:
    """Print the newest jobs, first those under the working directory."""
    from kuiper.cluster.runs.ledger import damage_of, damaged, jobs
    from kuiper.cluster.runs.project import is_here
    from kuiper.cluster.runs.watch import observe

    known = jobs()
    elsewhere = {job.run_dir for job in known if not is_here(job.paths)}
    seen = sorted(known, key=lambda job: job.run_dir not in elsewhere)[::-1][: None if every else limit]
    for path in damaged(known):
        note(f"{damage_of(path)}: that run is not listed")
    if len(seen) < len(known) and not quiet:
        note(f"the newest {len(seen)} of {len(known)} runs: `kuiper list --all` shows all, -n N another number")
    statuses = observe(seen)
    if as_json:
        print_json([job_json(job, status) for job, status in zip(seen, statuses, strict=True)])
        return
    if quiet:
        print("\n".join(job.run_id for job in seen))
        return
    if not seen:
        note("nothing has been submitted yet: `kuiper submit conf.yml`")
        return
    from rich.text import Text

    from kuiper.display.fitted_table import FittedTable

    has_others = seen[-1].run_dir in elsewhere
    has_modes = console().width >= NARROW or any(job.smoke for job in seen)
    columns = "job", "run id", "state", "submitted", *["mode"] * has_modes, "score", *["project"] * has_others
    table = FittedTable(*columns, box=None, pad_edge=False)
    for job, status in zip(seen, statuses, strict=True):
        state = Text(status.state.value, COLOURS.get(status.state.value, ""))
        score = score_text(status.evaluation or {})
        if marks_text(status):
            from kuiper.cluster.runs.ledger import unit_of

            score = ", ".join(filter(None, [score, marks_text(status, unit_of(job))]))
        project = [Text(short(job.project.folder))] if job.run_dir in elsewhere else []
        submitted = age(job.created) + job.from_submitter
        table.add_row(job.job_name, job.run_id, state, submitted, *[mode(job)] * has_modes, score, *project)
    console().print(table)
