"""Tasks: the loss, the loss of each sample, the scores by name, and the score that leads."""

from kuiper.tasks.binary import Binary
from kuiper.tasks.classification import Classification
from kuiper.tasks.language import Language
from kuiper.tasks.regression import Regression
from kuiper.tasks.tagging import Tagging
from kuiper.tasks.task import Task

__all__ = ["Binary", "Classification", "Language", "Regression", "Tagging", "Task"]
