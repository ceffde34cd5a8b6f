"""Small jobs that cover every algorithm, for tests that compare two ways to run a job."""

COMMON = {"dataset": "digits", "model": {"mlp": {"hidden": [32], "dropout": 0.2}}, "batch_size": 16, "seed": 7,
          "engine": "sequential", "eval_interval": 4}
STEPS = {"steps": 10, "optimizer": {"sgd": {"lr": 0.1, "momentum": 0.9, "nesterov": True}}}
NORMALISED = {"model": {"mlp": {"hidden": [32], "norm": "batch"}}}
FAMILIES = {
    "parameter_server": {
        **STEPS, "algorithm": "parameter_server", "worker_momentum": 0.5, "num_workers": 5,
        "num_byzantine": 1, "aggregator": "multi_krum", "attack": "fang_trimmed_mean"},
    "adam_trimmed_mean_optimal_alie": {
        "steps": 10, "algorithm": "parameter_server", "num_workers": 3, "num_byzantine": 1,
        "aggregator": "trimmed_mean", "attack": {"optimal_alie": {"evaluations": 8}}, "optimizer": "adam", "schedule": "cosine",
        "worker_momentum": {"storm": {"clip": 2.0}},
        **NORMALISED, "buffers": "aggregate", "precision": "bfloat16"},
    "parameter_server_top_k": {
        **STEPS, "algorithm": "parameter_server", "num_workers": 5, "num_byzantine": 1, "aggregator": "median",
        "attack": "ipm", "worker_momentum": 0.5, "compressor": {"top_k": {"ratio": 0.1}}},
    "crash": {
        **STEPS, "algorithm": "parameter_server", "num_workers": 4, "num_byzantine": 1,
        "aggregator": "median", "attack": "crash", "worker_momentum": "mu2", "optimizer": "anytime"},
    "all_reduce": {**STEPS, "algorithm": "all_reduce", "num_workers": 3, "num_byzantine": 1,
        "attack": "label_permutation", "row_dtype": "float16", **NORMALISED, "buffers": "reestimate", "validation": 0.1},
    "diloco": {
        "steps": 10, "algorithm": {"diloco": {"local_steps": 3, "fragments": 3, "mixing": 0.5}}, "num_workers": 4,
        "num_byzantine": 1, "aggregator": "trimmed_mean", "attack": "ipm", "compressor": "top_k"},
    "all_reduce_drop": {**STEPS, "algorithm": "all_reduce", "num_workers": 5, "num_byzantine": 1, "attack": "nan",
        "on_nan": "drop"},
    "all_reduce_top_k": {**STEPS, "algorithm": "all_reduce", "num_workers": 3, "compressor": "top_k"},
    "all_reduce_power_sgd": {**STEPS, "algorithm": "all_reduce", "num_workers": 5, "compressor": "power_sgd_all_reduce",
        **NORMALISED, "buffers": "aggregate"},
    "elastic_gossip_drop": {
        **STEPS, "algorithm": "elastic_gossip", "num_workers": 4, "num_byzantine": 1, "attack": "nan",
        "on_nan": "drop"},
    "elastic_gossip": {
        **STEPS, "algorithm": {"elastic_gossip": {"probability": 0.7}}, "num_workers": 4,
        "num_byzantine": 1, "attack": {"ipm": {"eps": 0.5}}},
    "gossiping_sgd": {
        **STEPS, "algorithm": {"gossiping_sgd": {"period": 2}}, "num_workers": 3, "num_byzantine": 1,
        "attack": "sign_flip", "row_dtype": "bfloat16", **NORMALISED, "buffers": "local", "validation": 0.2},
    "d_psgd": {
        **STEPS, "algorithm": {"d_psgd": {"probability": 0.8, "momentum": "mixed"}}, "num_workers": 5, "topology": "ring",
        "optimizer": {"sgd": {"lr": 0.1, "momentum": 0.9}}, **NORMALISED, "buffers": "local"},
    "d_psgd_adapt_first": {
        **STEPS, "algorithm": {"d_psgd": {"order": "adapt_then_combine", "momentum": "reset", "period": 2}},
        "num_workers": 4, "num_byzantine": 1, "attack": "dissensus", "topology": "random_regular", "topology.degree": 2,
        "optimizer": {"sgd": {"lr": 0.1, "momentum": 0.9}}},
    "no_comm": {**STEPS, "algorithm": "no_comm", "num_workers": 3},
    "sgp": {**STEPS, "algorithm": "sgp", "num_workers": 5, "topology": "exponential"},
    "osgp": {**STEPS, "algorithm": {"osgp": {"period": 2}}, "num_workers": 5, "topology": "one_peer_exponential"},
    "osgp_late": {
        **STEPS, "algorithm": "osgp", "num_workers": 4, "topology": "exponential", "devices": "lognormal",
        "clock": "virtual", "deadline": 0.05},
    "gradient_tracking_qsgd": {**STEPS, "algorithm": "gradient_tracking", "num_workers": 3, "compressor": "qsgd"},
    "d2": {**STEPS, "algorithm": "d2", "num_workers": 4, "topology": {"ring": {"weights": "lazy"}}},
    "exact_diffusion": {
        **STEPS, "algorithm": {"exact_diffusion": {"period": 2}}, "num_workers": 4, "topology": "star",
        "row_dtype": "bfloat16"},
    "gradient_tracking": {**STEPS, "algorithm": "gradient_tracking", "num_workers": 4, "topology": "matchings"},
    "quasi_global": {**STEPS, "algorithm": "quasi_global", "optimizer": "sgd", "num_workers": 4, "topology": "ring", **NORMALISED, "buffers": "reestimate"},
    "choco": {**STEPS, "algorithm": {"choco": {"gamma": 0.5}}, "num_workers": 4, "topology": "torus", "compressor": "none"},
    "deep_squeeze": {**STEPS, "algorithm": "deep_squeeze", "num_workers": 4, "topology": "chain", "row_dtype": "float16", "compressor": "none"},
    "d_psgd_qsgd": {
        **STEPS, "algorithm": {"d_psgd": {"momentum": "mixed"}}, "num_workers": 4, "topology": "ring", "compressor": "qsgd",
        "optimizer": {"sgd": {"lr": 0.1, "momentum": 0.9}}, **NORMALISED, "buffers": "aggregate"},
    "choco_top_k": {
        **STEPS, "algorithm": {"choco": {"gamma": 0.3}}, "num_workers": 5, "num_byzantine": 1, "attack": "sign_flip",
        "topology": "ring", "compressor": {"top_k": {"ratio": 0.1}}},
    "deep_squeeze_sign_norm": {
        **STEPS, "algorithm": {"deep_squeeze": {"gamma": 0.1}}, "num_workers": 4, "topology": "torus",
        "compressor": "sign_norm"},
    "relay_sgd": {
        **STEPS, "algorithm": "relay_sgd", "num_workers": 6, "num_byzantine": 1, "attack": "sign_flip",
        "topology": "tree", **NORMALISED, "buffers": "local"},
    "power_gossip": {**STEPS, "algorithm": "power_gossip", "num_workers": 4, "topology": "ring"},
    "robust_gossip": {
        **STEPS, "algorithm": "robust_gossip", "num_workers": 6, "num_byzantine": 1, "topology": "two_cliques", "f": 1,
        "attack": "cut", "aggregator": "cs_plus", "pre_aggregator": "nnm", **NORMALISED},
    "virtual_gossip": {
        **STEPS, "algorithm": "robust_gossip", "num_workers": 5, "topology": "ring", "devices": "lognormal",
        "clock": "virtual", "deadline": 0.05, "aggregator": "gts", "f": 1},
    "ad_psgd": {
        **STEPS, "algorithm": "ad_psgd", "num_workers": 5, "topology": "ring", "devices": "lognormal", "num_byzantine": 1,
        "attack": "ipm", "optimizer": {"sgd": {"lr": 0.05, "momentum": 0.5}}},
    "fedavg": {
        "rounds": 5, "algorithm": {"fedavg": {"clients_per_round": 3, "overcommit": 1.0, "local_steps": 3}},
        "num_workers": 4, "num_byzantine": 1,
        "attack": {"min_max": {"knowledge": "own", "batches": 2}},
        "partition": {"dirichlet": {"alpha": 1.0}}, "eval_interval": 2, "security": "none",
        "row_dtype": "bfloat16"},
    "fedavg_backdoor": {
        "rounds": 5, "algorithm": {"fedavg": {"clients_per_round": 3, "overcommit": 1.0, "local_steps": 2}},
        "num_workers": 4, "num_byzantine": 2, "attack": {"backdoor": {
            "patches": [[0, 0, 2, 1], [0, 7, 2, 1]], "distributed": True, "start": 2, "end": 4, "forced": 1,
            "local_steps": 3, "lr_scale": 0.5, "boost": 3, "neurotoxin": 0.05}}},
    "d_psgd_backdoor": {
        **STEPS, "algorithm": "d_psgd", "num_workers": 3, "num_byzantine": 1,
        "attack": {"backdoor": {"every": 2, "boost": 2, "neurotoxin": 0.05}}},
    "fedavg_power_sgd": {
        "rounds": 5, "algorithm": {"fedavg": {"clients_per_round": 3, "overcommit": 1.0, "local_steps": 3}},
        "num_workers": 4, "compressor": {"power_sgd": {"rank": 1}}, **NORMALISED, "buffers": "aggregate"},
    "fedprox": {
        "rounds": 5, "algorithm": {"fedprox": {"clients_per_round": 2, "overcommit": 1.0, "local_epochs": 0.1}},
        "num_workers": 2, "partition": {"dirichlet": {"alpha": 1.0}}, "server_optimizer": "fedyogi_oort", **NORMALISED,
        "buffers": "aggregate"},
    "central_dp": {  # round 1 is empty
        "rounds": 5, "algorithm": {"fedprox": {"clients_per_round": 1, "overcommit": 1.0, "local_steps": 2, "weighting": "uniform"}},
        "num_workers": 5, "num_byzantine": 1, "byzantine": [3], "attack": "sign_flip", "compressor": {"top_k": {"ratio": 0.5}},
        "central_dp": {"gaussian": {"clip": 0.05, "noise": 0.3, "randomness": "seed"}}, "server_optimizer": "fedadam"},
    "qfedavg": {
        "rounds": 5, "algorithm": {"qfedavg": {"clients_per_round": 2, "overcommit": 1.0, "local_steps": 2}},
        "num_workers": 2, "local_dp": {"gaussian": {"noise": 0.01, "randomness": "seed"}}, "server_optimizer": "fedavgm"},
    "fednova": {
        "rounds": 5, "algorithm": {"fednova": {"clients_per_round": 2, "overcommit": 1.0, "local_epochs": 0.1}},
        "num_workers": 2, "partition": {"dirichlet": {"alpha": 1.0}}, "server_optimizer": "fedadagrad"},
    "scaffold": {
        "rounds": 5, "algorithm": {"scaffold": {"clients_per_round": 3, "overcommit": 1.0, "local_steps": 2}},
        "num_workers": 4, "num_byzantine": 1, "attack": "ipm", "aggregator": "median"},
    "feddyn": {
        "rounds": 5, "algorithm": {"feddyn": {"clients_per_round": 2, "overcommit": 1.0, "local_steps": 2}},
        "num_workers": 3, "server_optimizer": "fedadam"},
    "foolsgold": {
        "rounds": 5, "algorithm": {"fedavg": {"clients_per_round": 3, "overcommit": 1.0, "local_steps": 2}},
        "num_workers": 4, "num_byzantine": 1, "attack": {"optimal_ipm": {"evaluations": 8}}, "aggregator": "foolsgold"},
    "fltrust_root": {
        **STEPS, "algorithm": "parameter_server", "num_workers": 3, "num_byzantine": 1, "worker_momentum": 0.5,
        "attack": {"optimal_alie": {"evaluations": 8, "knowledge": "own", "batches": 2}}, "aggregator": "fltrust_root",
        **NORMALISED, "buffers": "aggregate"},
    "flame": {
        "rounds": 5, "algorithm": {"fedavg": {"clients_per_round": 3, "overcommit": 1.0, "local_steps": 2}},
        "num_workers": 3, "aggregator": "flame", **NORMALISED, "buffers": "aggregate"},
    "fedbuff": {
        "rounds": 5, "algorithm": {"fedbuff": {"buffer": 2, "concurrency": 3, "local_steps": 2}}, "num_workers": 4,
        "devices": "lognormal"},
    "fedper": {
        "rounds": 5, "algorithm": {"fedper": {"clients_per_round": 2, "overcommit": 1.0, "local_steps": 2}},
        "num_workers": 3, "client_holdout": 0.25, "compressor": "top_k"},
    "fedbn": {
        "rounds": 5, "algorithm": {"fedbn": {"clients_per_round": 2, "overcommit": 1.0, "local_steps": 2}},
        "num_workers": 2, "client_holdout": 0.25, **NORMALISED, "buffers": "aggregate", "fine_tune_steps": 2},
    "ditto": {
        "rounds": 5, "algorithm": {"ditto": {"clients_per_round": 2, "overcommit": 1.0, "local_epochs": 0.1}},
        "num_workers": 2, "client_holdout": 0.25, "client_state_memory": 0},
    "local_only": {
        "rounds": 5, "algorithm": {"local_only": {"clients_per_round": 2, "overcommit": 1.0, "local_steps": 2}},
        "num_workers": 2, "client_holdout": 0.25},
    "language": {
        **STEPS, "algorithm": "all_reduce", "num_workers": 3, "num_byzantine": 1, "attack": "sign_flip",
        "dataset": {"synthetic_text": {"samples": 300}}, "model": "bigram", "row_dtype": "bfloat16", "validation": 0.1},
    "learn": {
        **STEPS, "algorithm": {"learn": {"asynchronous": False, "non_iid": True}}, "num_workers": 4, "steps": 5,
        "num_byzantine": 1, "aggregator": "median", "attack": {"ipm": {"eps": 0.5}}},
    "collectives": {
        **STEPS, "algorithm": {"collectives": {"asynchronous": False}}, "num_workers": 4,
        "num_byzantine": 1, "aggregator": "trimmed_mean", "attack": "sign_flip"},
    "byzsgd": {
        **STEPS, "algorithm": {"byzsgd": {"asynchronous": False, "gather_period": 2}}, "num_workers": 4,
        "num_byzantine": 1, "aggregator": "median", "attack": "alie", "num_servers": 4, "num_byzantine_servers": 1,
        "server_attack": {"ipm": {"eps": 0.5}}},
    "byzsgd_median": {
        **STEPS, "algorithm": {"byzsgd": {"asynchronous": False, "variant": "median", "model_rule": "trimmed_mean"}},
        "num_workers": 4, "aggregator": "average", "num_servers": 4, "num_byzantine_servers": 1,
        "server_attack": "sign_flip", "row_dtype": "bfloat16"},
}  # fmt: skip
# In its attempt i, process `at` brings about fault i once it has reached that step: an error, or the death of a process.
FAULTY = """
import json, os, pathlib, threading

from kuiper.errors import JobFailed

def faulty(step, steps):
    attempt = int(os.environ.get("KUIPER_ATTEMPT", 0))
    for when, what in {faults}[attempt : attempt + 1] if os.environ.get("KUIPER_PROCESS") == {at!r} else ():
        if step >= when:
            if what in ("error", "failure"):
                raise (RuntimeError if what == "error" else JobFailed)("of the test")
            [proc] = pathlib.Path({logs!r}).glob(f"*/{{os.environ['KUIPER_RUN']}}/{{what}}/proc.json")
            os.kill(json.loads(proc.read_text())["pid"], 9)
            threading.Event().wait()
    return 1.0
"""
