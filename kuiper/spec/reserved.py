"""The key names of release 0.3.0. A user's folder or group may have any other name, including that of a newer key."""

RESERVED_SECTIONS = frozenset({
    "allow", "auth", "exp_path", "job_conf", "job_name", "launcher", "limits", "log_path", "mode", "on_failure",
    "ps_ip", "secrets", "setup_commands", "study", "worker_ips",
})  # fmt: skip
"""The top-level keys that give a folder of their name a meaning. Do not add names here."""
RESERVED_KEYS = frozenset({
    "aggregator", "algorithm", "allow_different_data", "attack", "availability", "batch_size", "buffers", "byzantine",
    "byzantine_data", "byzantine_servers", "byzantine_timing", "central_dp", "checkpoint_interval", "client_holdout",
    "client_state_memory", "clip_grad_norm", "clock", "compressor", "dataset", "deadline", "device", "devices",
    "engine", "epochs", "eval_at_bytes", "eval_at_time", "eval_batch_size", "eval_interval", "f", "f_servers",
    "fine_tune_lr", "fine_tune_steps", "grad_accumulation", "init_from", "join_timeout", "loader_workers", "local_dp",
    "loss", "model", "num_byzantine", "num_byzantine_servers", "num_servers", "num_workers", "on_divergence", "on_nan",
    "optimizer", "partition", "partition_among", "pool", "ports", "pre_aggregator", "precision", "quorum", "rounds",
    "row_dtype", "running_buffers", "save_model", "schedule", "scored_clients", "scores", "security", "seed",
    "selector", "server_attack", "server_optimizer", "silence", "steps", "task", "threads", "topology", "tracker",
    "transport", "unused_parameters", "validation", "worker_momentum",
})  # fmt: skip
"""The keys of job_conf in 0.3.0. Any other name may be a user's folder or group already. Do not add names here."""
