_target_: kuiper.data.clients.natural
_doc_: one node per client of the dataset; clients outside the sample bounds are excluded
_by_client_: true
_types_: {max_samples: int}
_bounds_: {min_samples: [1, null], max_samples: [1, null]}
min_samples: 1
max_samples: null
