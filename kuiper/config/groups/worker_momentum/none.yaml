_target_: kuiper.optim.worker_momentum.WorkerMomentum
_default_: true
_doc_: workers send plain gradients
_bounds_: {clip: [1.0e-6, null]}
_types_: {clip: float}
# largest norm of a gradient; a longer one is scaled down
clip: null
