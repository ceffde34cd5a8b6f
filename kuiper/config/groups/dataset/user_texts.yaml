_target_: kuiper.data.datasets.user_texts.user_texts
_doc_: texts in root/{train,test}, one file for each user (Reddit, StackOverflow, blogs), as blocks of tokens
_source_: Lai et al. 2021
_task_: language
_inputs_: tokens
_raw_: true
_choices_: {storage: [auto, memory, mmap], predict: [masked, next]}
_shape_: [length]
_files_: {root: [[train, test]]}
_types_: {root: str, tokenizer: str}
_bounds_: {masked: [0.01, 0.99], length: [2, null], words: [1, null]}
_also_: {blog: {}, reddit: {}}
_only_with_: {words: {tokenizer: null}, masked: {predict: masked}}
# in full
root: ???
# masked: hidden tokens, others in each batch; next: the token behind each
predict: masked
# part of the tokens that is hidden
masked: 0.15
# tokens of a sample
length: 64
# of a vocabulary that is built from the training set
words: 10000
# a tokenizer.json, in full, in its place; needs pip install tokenizers
tokenizer: null
# memory: load all samples; mmap: memory-map them; auto: choose by size
storage: auto
# drop the incomplete last block of each file instead of padding it
drop_last: false
