_target_: kuiper.data.table.files.table
_doc_: texts or numeric features in CSV, Parquet or JSON Lines files, with a label and optionally a client column
_follows_task_: true
_raw_: true
_files_: {root: [["{train}", "{test}"]]}
_choices_: {storage: [auto, memory, mmap], predict: [next, masked], missing: [refuse, mean, median, zero]}
_types_: {train: str, test: str, root: str, text: str, text_pair: str, client: str, tokenizer: str}
_bounds_: {masked: [0.01, 0.99], length: [2, 1048576], words: [1, null]}
_only_with_: {words: {tokenizer: null}, masked: {predict: masked}, missing: {text: null}, standardise: {text: null}}
# the files, absolute or relative to root
train: ???
test: ???
# null is the spec's folder if both files are there; otherwise $KUIPER_DATA, or ~/.cache/kuiper/data without it
root: null
# input column of text, and the second one of a pair
text: null
text_pair: null
# numeric input columns; without any input column, all but the label and the client
features: []
# input columns to one-hot encode, with the categories of the training set
categorical: []
# value of a missing numeric feature; mean and median are those of the training set
missing: refuse
# column of the class, or of the numbers to predict
label: label
# column of client ids; each node gets the rows of one client
client: null
# class names in the order of the model's outputs; by default the sorted training labels
classes: []
# scale each feature to mean 0 and standard deviation 1 over the training set
standardise: true
# tokens at which a text is truncated
length: 128
# size of the vocabulary that is built for a model that is not pretrained
words: 10000
# absolute path of a tokenizer.json that replaces this vocabulary
tokenizer: null
# with task language: predict the next token or masked ones
predict: next
# probability that a token is masked
masked: 0.15
# memory: load all samples; mmap: memory-map them; auto: choose by size
storage: auto
