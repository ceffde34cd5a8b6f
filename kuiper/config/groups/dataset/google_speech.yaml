_target_: kuiper.data.datasets.speech.google_speech
_doc_: spoken words, wav files in root/{train,test}, as 32 mel bands x 32 frames; speakers are clients
_source_: Warden 2018
_task_: speech
_choices_: {augment: [amplitude, speed, background_noise, time_stretch, time_shift], storage: [auto, memory, mmap, files]}
_shape_: [1, 32, 32]
_files_: {root: [[train, test]]}
_suffixes_: [.wav, .csv]
_clients_: [client_data_mapping/train.csv, train.csv]
_types_: {root: str, normalize: dict}
# in full: WORD_SPEAKER_nohash_K.wav in train and test, or files that client_data_mapping/{train,test}.csv list
root: ???
# any of time_stretch, time_shift, applied in this order
augment: [time_stretch, time_shift]
# {mean, std} in decibels, one number or one per channel; null: those of the training set
normalize: null
# memory: load all samples; mmap: memory-map them; files: decode each batch; auto: choose by size
storage: auto
