"""Datasets with named columns: CSV, Parquet and JSON Lines files, and Hugging Face datasets."""
