_target_: kuiper.tasks.segmentation.Segmentation
_doc_: one class per pixel, voxel or time step; the primary metric is mean_iou
_targets_: masks
_losses_: [cross_entropy]
_kuiper_: speech    # Kuiper's scripts plot top_1 of this task
# target of positions that do not count; with -100, neither does the ignore_index of your loss
ignore_index: -100
