_target_: kuiper.data.datasets.stackoverflow_tags.stackoverflow_tags
_doc_: tags of StackOverflow's questions, from TensorFlow Federated's HDF5 files in root; needs pip install h5py
_source_: Lai et al. 2021
_task_: tagging
_inputs_: tokens
_choices_: {storage: [auto, memory, mmap]}
_shape_: [length]
_classes_: tags
_files_: {root: [[stackoverflow_train.h5, stackoverflow_test.h5]]}
_types_: {root: str}
_bounds_: {words: [1, null], tags: [1, null], length: [1, null]}
# in full
root: ???
# of the vocabulary of texts
words: 10000
# the most frequent ones
tags: 500
# words of a question, of which longer ones are cut
length: 256
# memory: load all samples; mmap: memory-map them; auto: choose by size
storage: auto
