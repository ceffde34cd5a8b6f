_target_: kuiper.data.table.huggingface.huggingface
_doc_: texts, images or numeric features of a Hugging Face dataset, from the Hub or a folder
_source_: Lhoest et al. 2021
_follows_task_: true
_raw_: true
_requires_: {datasets: datasets}
_choices_: {storage: [auto, memory, mmap], predict: [next, masked], missing: [refuse, mean, median, zero], augment: [random_crop, random_crop_black, random_crop_zeros, random_flip, cutout, _target_]}
_types_: {name: str, subset: str, revision: str, normalize: dict, image: str, text: str, text_pair: str, client: str, tokenizer: str}
_bounds_: {masked: [0.01, 0.99], length: [2, 1048576], words: [1, null], size: [1, 4096]}
_only_with_: {words: {tokenizer: null}, masked: {predict: masked}, size: {text: null}, missing: {text: null, image: null}, standardise: {text: null, image: null}}
# a repository on the Hub, or the absolute path of a folder
name: ???
# configuration of the dataset, such as sst2 of nyu-mll/glue
subset: null
# a branch, tag or commit of the repository
revision: null
# names of the splits
train: train
test: test
# input column of images
image: null
# side of an image in pixels, for a model that is not pretrained
size: 32
# {mean, std} of pixels in [0, 1]; by default those of the training set
normalize: null
# names of augmentations, and torchvision transforms as {_target_: ...}; applied in this order
augment: []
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
