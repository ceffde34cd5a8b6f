"""A classifier on the mean of the token embeddings, which is how most sentence embedding models were trained."""

from typing import Any

import torch
from torch import Tensor, nn


class MeanPooled(nn.Module):
    """A linear layer on the mean of a backbone's last hidden states, without padding.

    Args:
        backbone: a model of `transformers.AutoModel`, with or without an adapter. Its `num_labels` sizes the layer.
    """

    def __init__(self, backbone: Any) -> None:
        super().__init__()
        self.backbone, self.config = backbone, backbone.config
        self.classifier = nn.Linear(self.config.hidden_size, self.config.num_labels)
        if (unused := getattr(backbone, "pooler", None)) is not None:
            unused.requires_grad_(False)

    def forward(self, input_ids: Tensor, attention_mask: Tensor | None = None, **inputs: Tensor) -> Tensor:
        """Return the logits (B, classes)."""
        states = self.backbone(input_ids=input_ids, attention_mask=attention_mask, **inputs).last_hidden_state
        weights = (torch.ones_like(input_ids) if attention_mask is None else attention_mask)[..., None]
        return self.classifier((states * weights).sum(1) / weights.sum(1).clamp(min=1))
