_target_: kuiper.devices.availability.always
_default_: true
_doc_: every client is always online
