/* The part of NVML that PyTorch uses. With it, torch counts the cards without starting CUDA. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { NOT_SUPPORTED = 3, UUID_LENGTH = 40 };

static const char *cards(void) { return getenv("STAND_IN_CARDS") ?: ""; }

int nvmlInit(void) { return 0; }
int nvmlInit_v2(void) { return 0; }
int nvmlSystemGetCudaDriverVersion_v2(int *version) { *version = 13000; return 0; }
int nvmlDeviceGetCount_v2(int *count) { *count = (strlen(cards()) + 1) / (UUID_LENGTH + 1); return 0; }

/* A handle is the card's index plus 1. */
int nvmlDeviceGetHandleByIndex_v2(int index, long *handle) { *handle = index + 1; return 0; }
int nvmlDeviceGetHandleByPciBusId_v2(const char *bus, long *handle) { *handle = 1; return 0; }
int nvmlDeviceGetUUID(int handle, char *uuid, unsigned size) {
  snprintf(uuid, size, "%.*s", UUID_LENGTH, cards() + (handle - 1) * (UUID_LENGTH + 1));
  return 0;
}

int nvmlDeviceGetComputeRunningProcesses(long handle, unsigned *count, void *processes) { *count = 0; return 0; }
int nvmlDeviceGetNvLinkRemoteDeviceType(void) { return NOT_SUPPORTED; }
int nvmlDeviceGetNvLinkRemotePciInfo_v2(void) { return NOT_SUPPORTED; }
