"""Network faults below TCP: each real node runs in a network namespace of its own, and faults are applied to packets.

    layout.py           addresses and links between the namespaces
    traffic_control.py  translates faults to rules of `ip`, and to impairments of packets
    packet_queue.py     applies these: delay, loss, reordering and limited bandwidth
    network.py          the namespaces of one run, and the cluster of `kvstore chaos live --below-tcp`

A node whose messages are dropped by fault injection (`kvstore/server/fault_injection`) detects the cut at once, and its
connections stay intact. Below TCP packets vanish: connections hang, and neither end is notified.
"""
