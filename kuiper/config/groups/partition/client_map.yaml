_target_: kuiper.data.clients.natural
_doc_: one node per client, from lists of sample indices or an Oort or FedScale file
_source_: Lai et al. 2021
_by_client_: true
_client_map_: path
_beside_: [path]
_files_: {path: [.]}
_types_: {path: str, max_samples: int}
_bounds_: {min_samples: [1, null], max_samples: [1, null]}
# a CSV of client_id,sample_path,label_name,label_id; a pickle {sample name: client number};
# or {client: [sample indices]} as JSON, a Python literal, a pickle, or from np.save or torch.save
path: ???
min_samples: 1
max_samples: null
