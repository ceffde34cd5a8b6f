_target_: kuiper.models.torchvision_model.torchvision_model
_doc_: any torchvision classifier by name, untrained
_engine_: sequential
_image_: {}
_also_:
  resnet34: {name: resnet34}
  resnet101: {name: resnet101}
  resnet152: {name: resnet152}
  vgg16: {name: vgg16}
  vgg19: {name: vgg19}
  googlenet: {name: googlenet}
  inception: {name: inception_v3}
  densenet121: {name: densenet121}
  mobilenetv2: {name: mobilenet_v2}
  mobilenet: {name: mobilenet_v2}
  shufflenet: {name: shufflenet_v2_x2_0}
  efficientnetb0: {name: efficientnet_b0}
_losses_: [cross_entropy, mse, bce]
name: resnet18
