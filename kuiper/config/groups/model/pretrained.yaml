_target_: kuiper.models.pretrained.model.pretrained
_doc_: a text or image model of transformers or timm, from the Hugging Face Hub or a folder; optionally with LoRA
_source_: Wolf et al. 2020; Hu et al. 2022
_engine_: sequential
_inputs_: raw
_requires_: {transformers: pretrained, peft: pretrained, timm: pretrained}
_losses_: [cross_entropy, mse, bce]
_choices_: {pooling: [model, mean], frozen_dtype: [float32, bfloat16]}
_types_: {name: str, revision: str, lora: dict}
# a repository on the Hub, or a folder such as ./bert
name: ???
# a branch, tag or commit of the repository
revision: null
# false: the architecture and the tokenizer, with random weights
weights: true
# values that replace those of the model's config.json
config: {}
# of a text classifier: the head of transformers, or a linear layer on the mean token embedding
pooling: model
# patterns of parameter names that are not trained; '!pattern' exempts
freeze: []
# {r: 8, alpha: 8, dropout: 0, targets: [...], method: fedit or ffa}: train a LoRA adapter and the head only
lora: null
# bfloat16: frozen weights take half the memory, and the model computes in bfloat16; trained ones stay float32
frozen_dtype: float32
# run Python code that comes with the model
trust_remote_code: false
