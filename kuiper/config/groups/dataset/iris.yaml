_target_: kuiper.data.datasets.small.iris
_doc_: Fisher's iris, 150 flowers of 3 classes; ships with scikit-learn
_samples_: {plus: 150, test_samples: -1}
_shape_: [4]
_classes_: 3
_bounds_: {test_samples: [1, 148]}
test_samples: 30
