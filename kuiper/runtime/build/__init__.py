"""Build the parts of a job from its resolved configuration: data, model, metrics, aggregators and algorithm."""

from kuiper.runtime.build.builder import Builder as Builder
