"""A small job for each task."""

from typing import Any

LINEAR = {"optimizer": {"sgd": {"lr": 0.5}}}
# What a job says; the leading score that it reaches; its axis; Kuiper's word, and what Kuiper's script then plots.
JOBS: dict[str, tuple[dict[str, Any], str, float, str, str]] = {
    "classification": ({"dataset": "synthetic", **LINEAR}, "top_1", 95, "Test accuracy", "cv"),
    "speech": ({"dataset": "synthetic", "task": "speech", **LINEAR}, "top_1", 95, "Test accuracy", "speech"),
    "language": (
        {"dataset": "synthetic_text", "model": "bigram", "optimizer": {"sgd": {"lr": 20.0}}},
        "perplexity", 7.5, "Test perplexity", "nlp"),
    "regression": ({"dataset": "synthetic_regression", "optimizer": {"sgd": {"lr": 0.1}}}, "rmse", 0.2, "Test RMSE", "nlp"),
    "tagging": ({"dataset": "synthetic_tags", "optimizer": {"sgd": {"lr": 5.0}}}, "top_1", 80, "Test accuracy", "cv"),
    "binary": ({"dataset": {"synthetic": {"classes": 2}}, "task": "binary", **LINEAR}, "top_1", 95, "Test accuracy", "speech"),
    "custom": ({"dataset": "synthetic_regression", "task": "custom", "loss": {"_target_": "torch.nn.HuberLoss"}, **LINEAR}, "loss", 0.1, "Test loss", "nlp"),
    "segmentation": (
        {"dataset": {"_target_": "plain_pytorch.data", "kind": "masks"}, "task": "segmentation",
         "model": {"_target_": "torch.nn.Conv2d", "_args_": [2, 2, 1]}, **LINEAR}, "mean_iou", 90, "Test mean IoU", "speech"),
}  # fmt: skip
