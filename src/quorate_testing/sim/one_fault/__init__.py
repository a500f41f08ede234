"""The one-fault workload: while one host at a time is faulty, every reply must equal a single Redis's.

Read `clients` first: it is the whole check, and the trial on real processes shares it. `commands` draws its commands,
`single_redis` gives the right replies in the simulator, and `run` injects the faults. In `claims`, clients race
for the same keys under those faults, and in `locks` for locks. `sides` runs `partition_table` in a lasting partition.
`sick_hosts` adds disk errors and distance, under which the healthy hosts must answer in time.
"""
