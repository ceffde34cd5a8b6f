_target_: kuiper.data.client_images.femnist
_doc_: grayscale images listed in root/client_data_mapping/{train,test}.csv; for LEAF's JSON files use leaf
_source_: Lai et al. 2022
_choices_: {augment: [random_crop, random_flip]}
_shape_: [1, size, size]
_files_: {root: [[client_data_mapping/train.csv, client_data_mapping/test.csv], [train.csv, test.csv]]}
_clients_: [client_data_mapping/train.csv, train.csv]
_types_: {root: str}
_bounds_: {size: [1, 4096]}
# in full
root: ???
size: 28
# any of random_crop, random_flip, applied in this order
augment: []
