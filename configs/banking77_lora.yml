# Get the data first: python manager.py download banking77
# Install these libraries too: pip install transformers peft timm
# Federated LoRA fine-tuning of all-MiniLM-L6-v2 on Banking77 (Casanueva et al. 2020, CC BY 4.0).
# Each round, 4 of 10 clients train the adapter and the head; only these are sent. See docs/pretrained.md.
job_name: banking77-lora
ps_ip: localhost
worker_ips: [localhost:2]
job_conf:
  algorithm: {fedavg: {clients_per_round: 4, local_steps: 5}}
  num_workers: 10
  dataset:
    table: {train: banking77/train.csv, test: banking77/test.csv, text: text, label: category, length: 32}
  model:
    pretrained:
      name: sentence-transformers/all-MiniLM-L6-v2
      pooling: mean
      lora: {r: 8, alpha: 16, targets: [query, value], method: fedit}  # ffa freezes the A matrices
      config: {hidden_dropout_prob: 0, attention_probs_dropout_prob: 0}
  optimizer: {adamw: {lr: 0.005}}
  batch_size: 16
  rounds: 15
  eval_interval: 15
  eval_batch_size: 8
  join_timeout: 600  # each host downloads the model at its first start
  seed: 1
