_target_: kuiper.data.datasets.synthetic.synthetic_regression
_doc_: linear regression with noise, generated from the seed
_task_: regression
_samples_: {samples: 1}
_shape_: [features]
_classes_: outputs
_bounds_:
  samples: [1, null]
  test_samples: [1, null]
  features: [1, null]
  outputs: [1, null]
  noise: [0, null]
samples: 2000
test_samples: 500
features: 20
outputs: 1
noise: 0.1
