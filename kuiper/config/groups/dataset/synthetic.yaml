_target_: kuiper.data.datasets.synthetic.synthetic
_doc_: Gaussian blobs, generated from the seed
_samples_: {samples: 1}
_shape_: [features]
_classes_: classes
_bounds_:
  samples: [1, null]
  test_samples: [1, null]
  features: [1, null]
  classes: [2, null]
  noise: [0, null]
samples: 2000
test_samples: 500
features: 20
classes: 10
noise: 1.0
