"""A parameter server: arrays to which workers add.

`parameters`  the calls, and the steps of a push
`blocks`      the settings of an array, and how they divide it into blocks
`layout`      all kinds of stored keys
"""
