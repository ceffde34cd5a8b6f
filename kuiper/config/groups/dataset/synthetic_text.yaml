_target_: kuiper.data.datasets.synthetic.synthetic_text
_doc_: next-token prediction on a Markov chain, generated from the seed
_task_: language
_inputs_: tokens
_samples_: {samples: 1}
_shape_: [length]
_classes_: tokens
_bounds_:
  samples: [1, null]
  test_samples: [1, null]
  length: [1, null]
  tokens: [2, null]
  contrast: [0, null]
samples: 2000
test_samples: 500
length: 16
tokens: 20
contrast: 2.0
