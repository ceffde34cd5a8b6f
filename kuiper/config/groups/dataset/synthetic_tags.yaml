_target_: kuiper.data.datasets.synthetic.synthetic_tags
_doc_: linear multi-label classification, generated from the seed
_task_: tagging
_samples_: {samples: 1}
_shape_: [features]
_classes_: tags
_bounds_:
  samples: [1, null]
  test_samples: [1, null]
  features: [1, null]
  tags: [1, null]
samples: 2000
test_samples: 500
features: 20
tags: 10
threshold: 1.0
