"""The lines in which `check` describes a training job."""

from kuiper.kinds.training.summary import summary_rows


def summary(config, *inferred, **named):
    return [f"ok: {config['job']['job_name']}", *(f"  {name:<10} {text}" for name, text in summary_rows(config, *inferred, **named))]
