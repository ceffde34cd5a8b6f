/* The part of CUDA's runtime and driver that PyTorch uses.

   The host cannot read a device address, as with a real card. The values lie at a fixed distance from it, in the mirror.
   While kernels.py runs an operator's host code, launches and copies are counted and do nothing. */
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <execinfo.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include <driver_types.h>

enum { MOST_CARDS = 8, MOST_BLOCKS = 1 << 14, UUID_LENGTH = 40, PAGE = 4096, PINNED = -1, PROCESSORS = 82 };
enum { CONTEXT_MIB = 300, LARGEST_FILLED = 1 << 30 };

struct { long launches, copies, reads, waits; } stand_in_usage;
char *stand_in_memory, *stand_in_mirror;
const size_t stand_in_span = 64UL << 30;

static __thread int is_in_operator, current_device, last_error;

void stand_in_set_in_operator(int value) { is_in_operator = value; }

static int fail(int error) { return last_error = error; }
int cudaGetLastError(void) { int error = last_error; last_error = 0; return error; }
int cudaPeekAtLastError(void) { return last_error; }

/* Cards */

static int device_count = -1, card_of_device[MOST_CARDS];
static size_t capacity;
static pid_t owner;

/* Return the index of the card that an entry of CUDA_VISIBLE_DEVICES names, or -1. */
static int card_named(const char *entry, const char *cards, int card_count) {
  if (*entry >= '0' && *entry <= '9') return atoi(entry) < card_count ? atoi(entry) : -1;
  for (int card = 0; *entry == 'G' && card < card_count; card++)
    if (!strncmp(entry, cards + card * (UUID_LENGTH + 1), strcspn(entry, ","))) return card;
  return -1;
}

static void find_devices(void) {
  const char *cards = getenv("STAND_IN_CARDS") ?: "", *entry = getenv("CUDA_VISIBLE_DEVICES") ?: "0,1,2,3,4,5,6,7";
  int card, found = 0, card_count = (strlen(cards) + 1) / (UUID_LENGTH + 1);
  while (found < MOST_CARDS && (card = card_named(entry, cards, card_count)) >= 0) {
    card_of_device[found++] = card;
    entry += strcspn(entry, ",");
    if (*entry) entry++;
  }
  capacity = (size_t)atol(getenv("STAND_IN_MIB") ?: "12288") << 20;
  owner = getpid();
  device_count = found;
}

/* The result of most calls. Like the driver, this reads the variables once, and does not survive a fork. */
static int status(void) {
  if (device_count < 0) find_devices();
  if (!device_count) return cudaErrorNoDevice;
  return owner == getpid() ? cudaSuccess : fail(cudaErrorInitializationError);
}

int cudaDriverGetVersion(int *version) { *version = 13000; return 0; }
int cudaGetDeviceCount(int *count) { *count = status() ? 0 : device_count; return status(); }
int cudaGetDevice(int *device) { *device = current_device; return status(); }
int cudaDeviceCanAccessPeer(int *can, int device, int peer) { *can = 0; return status(); }
int cuDevicePrimaryCtxGetState(int device, unsigned *flags, int *is_active) { *flags = 0; *is_active = device_count > 0; return 0; }

int cudaSetDevice(int device) {
  if (status()) return status();
  if (device >= device_count) return fail(cudaErrorInvalidDevice);
  current_device = device;
  return 0;
}

/* The properties are those of an RTX 3090. */
int cudaGetDeviceProperties(struct cudaDeviceProp *properties, int device) {
  if (status()) return status();
  *properties = (struct cudaDeviceProp){
    .name = "Stand-in GPU", .uuid = {{1 + card_of_device[device]}}, .pciBusID = 1 + card_of_device[device],
    .major = 8, .minor = 6, .totalGlobalMem = capacity, .l2CacheSize = 6 << 20, .unifiedAddressing = 1,
    .multiProcessorCount = PROCESSORS, .warpSize = 32, .maxGridSize = {INT32_MAX, 65535, 65535},
    .maxThreadsDim = {1024, 1024, 64}, .maxThreadsPerBlock = 1024, .maxThreadsPerMultiProcessor = 1536,
    .maxBlocksPerMultiProcessor = 16, .regsPerBlock = 65536, .regsPerMultiprocessor = 65536,
    .sharedMemPerBlock = 49152, .sharedMemPerBlockOptin = 101376, .sharedMemPerMultiprocessor = 102400,
  };
  return 0;
}

int cudaDeviceGetAttribute(int *value, int attribute, int device) {
  switch (attribute) {
    case cudaDevAttrMultiProcessorCount: *value = PROCESSORS; break;
    case cudaDevAttrComputeCapabilityMajor: *value = 8; break;
    case cudaDevAttrComputeCapabilityMinor: *value = 6; break;
    case cudaDevAttrMaxGridDimX: *value = INT32_MAX; break;
    case cudaDevAttrMaxSharedMemoryPerBlock:
    case cudaDevAttrMaxSharedMemoryPerBlockOptin: *value = 49152; break;
    default: *value = 1024;
  }
  return status();
}

/* Memory */

static struct block { char *address; size_t size; int device; /* or PINNED */ } blocks[MOST_BLOCKS];
static int block_count;
static size_t next_offset, used[MOST_CARDS];
static pthread_mutex_t blocks_lock = PTHREAD_MUTEX_INITIALIZER;

__attribute__((constructor)) static void reserve_addresses(void) {
  int flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE;
  stand_in_memory = mmap(NULL, stand_in_span, PROT_NONE, flags, -1, 0);
  stand_in_mirror = mmap(NULL, stand_in_span, PROT_READ | PROT_WRITE, flags, -1, 0);
}

static int is_on_device(const void *address) { return (size_t)((char *)address - stand_in_memory) < stand_in_span; }

static char *values_at(const void *address) {
  return is_on_device(address) ? stand_in_mirror + ((char *)address - stand_in_memory) : (char *)address;
}

/* With STAND_IN_USAGE, processes share the memory of a card. Each keeps its MiB in the file CARD-PID of that folder. */

static size_t used_by_others(int device) {
  DIR *folder = opendir(getenv("STAND_IN_USAGE") ?: "");
  size_t total = 0;
  for (struct dirent *entry; folder && (entry = readdir(folder));) {
    int card, pid, file;
    char text[32] = "";
    if (sscanf(entry->d_name, "%d-%d", &card, &pid) < 2 || card != card_of_device[device] || pid == getpid() || kill(pid, 0)) continue;
    if ((file = openat(dirfd(folder), entry->d_name, O_RDONLY)) < 0) continue;
    if (read(file, text, sizeof text - 1) > 0) total += (size_t)atol(text) << 20;
    close(file);
  }
  if (folder) closedir(folder);
  return total;
}

static void publish_usage(int device) {
  char path[PAGE];
  if (!getenv("STAND_IN_USAGE")) return;
  snprintf(path, sizeof path, "%s/%d-%d", getenv("STAND_IN_USAGE"), card_of_device[device], getpid());
  int file = open(path, O_WRONLY | O_CREAT, 0644);
  dprintf(file, "%-15zu\n", CONTEXT_MIB + (used[device] >> 20));
  close(file);
}

static size_t free_memory(int device) {
  size_t taken = used[device] + used_by_others(device) + (getenv("STAND_IN_USAGE") ? (size_t)CONTEXT_MIB << 20 : 0);
  return taken < capacity ? capacity - taken : 0;
}

static void *add_block(size_t size, int device) {
  pthread_mutex_lock(&blocks_lock);
  size_t rounded = (size + PAGE - 1) / PAGE * PAGE;
  char *address = device == PINNED ? aligned_alloc(PAGE, rounded) : stand_in_memory + next_offset;
  if (device != PINNED) {
    next_offset += rounded;
    used[device] += size;
    publish_usage(device);
  }
  blocks[block_count++] = (struct block){address, size, device};
  pthread_mutex_unlock(&blocks_lock);
  return address;
}

static struct block *block_around(const void *address) {
  for (struct block *block = blocks; block < blocks + block_count; block++)
    if ((size_t)((char *)address - block->address) < block->size) return block;
  return NULL;
}

int cudaMalloc(void **address, size_t size) {
  if (status()) return status();
  if (size > free_memory(current_device) || next_offset + size > stand_in_span) return fail(cudaErrorMemoryAllocation);
  *address = add_block(size, current_device);
  /* NaN shows a read of memory that was never written. A larger block takes the host's memory only once it is used. */
  if (size <= LARGEST_FILLED) memset(values_at(*address), 0xff, size);
  return 0;
}

int cudaHostAlloc(void **address, size_t size, unsigned flags) {
  if (!status()) *address = add_block(size, PINNED);
  return status();
}

int cudaFree(void *address) {
  pthread_mutex_lock(&blocks_lock);
  struct block *block = block_around(address);
  if (block && block->device == PINNED) {
    free(address);
  } else if (block) {
    madvise(values_at(address), block->size, MADV_DONTNEED);
    used[block->device] -= block->size;
    publish_usage(block->device);
  }
  if (block) *block = blocks[--block_count];
  pthread_mutex_unlock(&blocks_lock);
  return 0;
}

int cudaFreeHost(void *address) { return cudaFree(address); }

int cudaMemGetInfo(size_t *available, size_t *total) {
  int error = status();
  *available = error ? 0 : free_memory(current_device);
  *total = capacity;
  return error;
}

int cudaPointerGetAttributes(struct cudaPointerAttributes *attributes, const void *address) {
  struct block *block = block_around(address);
  attributes->type = !block ? cudaMemoryTypeUnregistered : block->device == PINNED ? cudaMemoryTypeHost : cudaMemoryTypeDevice;
  attributes->device = block && block->device != PINNED ? block->device : current_device;
  return status();
}

/* Copies. Inside an operator, the values do not exist yet, so the host reads zeros. */

int cudaMemcpyAsync(void *to, const void *from, size_t size, int kind, void *stream) {
  if (status()) return status();
  stand_in_usage.copies++;
  stand_in_usage.reads += is_on_device(from) && !is_on_device(to);
  if (!is_in_operator) memmove(values_at(to), values_at(from), size);
  else if (!is_on_device(to)) memset(to, 0, size);
  return 0;
}

int cudaMemcpy(void *to, const void *from, size_t size, int kind) {
  stand_in_usage.waits++;
  return cudaMemcpyAsync(to, from, size, kind, NULL);
}

int cudaMemcpyPeerAsync(void *to, int to_device, const void *from, int from_device, size_t size, void *stream) {
  return cudaMemcpyAsync(to, from, size, cudaMemcpyDeviceToDevice, stream);
}

int cudaMemcpy2DAsync(char *to, size_t to_pitch, const char *from, size_t from_pitch, size_t width, size_t height) {
  stand_in_usage.copies++;
  for (size_t row = 0; !is_in_operator && row < height; row++)
    memmove(values_at(to) + row * to_pitch, values_at(from) + row * from_pitch, width);
  return status();
}

int cudaMemsetAsync(void *address, int value, size_t size, void *stream) {
  stand_in_usage.copies++;
  if (!is_in_operator) memset(values_at(address), value, size);
  return status();
}

/* Launches. One outside an operator would leave wrong values. It ends the process, since an error could be caught. */

static int launch(void) {
  stand_in_usage.launches++;
  if (!is_in_operator) {
    void *frames[16];
    fputs("stand-in GPU: a kernel was launched without values\n", stderr);
    backtrace_symbols_fd(frames, backtrace(frames, 16), STDERR_FILENO);
    abort();
  }
  return status();
}

#define LAUNCH(name) int name() { return launch(); }
LAUNCH(cudaLaunchKernel) LAUNCH(__cudaLaunchKernel) LAUNCH(cudaLaunchKernelExC) LAUNCH(cudaLaunchCooperativeKernel)
LAUNCH(cuLaunchKernel)

int __cudaPushCallConfiguration() { return 0; }
int __cudaPopCallConfiguration() { return 0; }
int cudaOccupancyMaxActiveBlocksPerMultiprocessor(int *count) { *count = 4; return 0; }
int cudaOccupancyMaxActiveBlocksPerMultiprocessorWithFlags(int *count) { *count = 4; return 0; }

int cudaFuncGetAttributes(struct cudaFuncAttributes *attributes, const void *kernel) {
  *attributes = (struct cudaFuncAttributes){.ptxVersion = 86, .binaryVersion = 86, .maxThreadsPerBlock = 1024, .numRegs = 32};
  return 0;
}

/* Streams, events and handles. All work is done when its call returns. */

#define WAIT(name) int name() { stand_in_usage.waits++; return status(); }
WAIT(cudaStreamSynchronize) WAIT(cudaDeviceSynchronize) WAIT(cudaEventSynchronize)

static uintptr_t last_handle = 0x1000;
#define CREATE(name) int name(uintptr_t *handle) { *handle = __sync_add_and_fetch(&last_handle, 16); return status(); }
CREATE(cudaStreamCreateWithPriority) CREATE(cudaStreamCreateWithFlags) CREATE(cudaEventCreateWithFlags) CREATE(cudaEventCreate)
CREATE(__cudaGetKernel) CREATE(cuModuleLoadData) CREATE(cuModuleGetFunction) CREATE(cuCtxGetCurrent) CREATE(cuDevicePrimaryCtxRetain)
CREATE(cublasCreate_v2) CREATE(cublasLtCreate) CREATE(cudnnCreate) CREATE(cudnnCreateTensorDescriptor)

#define SUCCEED(name) int name() { return status(); }
SUCCEED(cudaEventRecord) SUCCEED(cudaEventRecordWithFlags) SUCCEED(cudaEventQuery) SUCCEED(cudaEventDestroy)
SUCCEED(cudaStreamQuery) SUCCEED(cudaStreamWaitEvent) SUCCEED(cudaStreamDestroy) SUCCEED(cudaThreadExchangeStreamCaptureMode)
SUCCEED(cudaFuncSetAttribute) SUCCEED(cuCtxSetCurrent) /* With cuInit, NVRTC would look for the cache of the driver. */

int cudaDeviceGetStreamPriorityRange(int *least, int *greatest) { *least = 0; *greatest = -5; return 0; }
int cudaStreamIsCapturing(void *stream, int *capture) { *capture = cudaStreamCaptureStatusNone; return status(); }
int cudaStreamGetCaptureInfo(void *stream, int *capture) { return cudaStreamIsCapturing(stream, capture); }
int cudaEventElapsedTime(float *milliseconds) { *milliseconds = 1; return 0; }

static int unsupported(void) { return cudaErrorNotSupported; }

int cudaGetDriverEntryPointByVersion(const char *name, void **function, unsigned version, unsigned long long flags, int *result) {
  *function = dlsym(RTLD_DEFAULT, name) ?: (void *)unsupported;
  if (result) *result = cudaDriverEntryPointSuccess;
  return 0;
}

/* cuBLAS and cuDNN. These functions have results that torch reads; build.py writes the stubs of all others. */

typedef void *any;
int cublasLtMatmulAlgoGetHeuristic(any a, any b, any c, any d, any e, any f, any g, int wanted, any algorithms, int *found) { *found = 1; return 0; }
int cudnnGetBatchNormalizationForwardTrainingExWorkspaceSize(any a, any b, any c, any d, any e, any f, any g, any h, size_t *size) { return *size = 0; }
int cudnnGetBatchNormalizationTrainingExReserveSpaceSize(any a, any b, any c, any d, any e, size_t *size) { return *size = 0; }
int cudnnGetBatchNormalizationBackwardExWorkspaceSize(any a, any b, any c, any d, any e, any f, any g, any h, any i, any j, size_t *size) { return *size = 0; }

/* No storage is so large, so torch does not look for the weights of a recurrent layer in a flat buffer. */
int cudnnGetRNNWeightSpaceSize(any handle, any descriptor, size_t *size) { *size = stand_in_span; return 0; }

#include "library_stubs.h"
