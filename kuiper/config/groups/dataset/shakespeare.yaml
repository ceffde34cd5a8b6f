_target_: kuiper.data.datasets.shakespeare.shakespeare
_doc_: next-word prediction on 1 MB of Shakespeare's plays, read from root; the 185 speakers are clients
_source_: Karpathy 2015
_task_: language
_inputs_: tokens
_raw_: true
_shape_: [length]
_files_: {root: [[shakespeare/train, shakespeare/test]]}
_types_: {root: str}
_bounds_: {length: [2, null], words: [1, null]}
# the folder that holds shakespeare; null is $KUIPER_DATA, or ~/.cache/kuiper/data without it
root: null
# tokens of a sample
length: 64
# of a vocabulary that is built from the training set
words: 10000
