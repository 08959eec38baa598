"""What all benchmarks share: workloads, arrival times, percentiles, processes, the interface of a store, reports."""
