"""Pretrained models of transformers and timm: loading, preprocessing, freezing, LoRA and export.

The libraries are optional, and are imported only when a model is used.
"""
