"""The mixed workload: Redis commands of every feature on the same few keys, judged by the model (`sim/model`)."""
