"""Replicated classes: the decorators, the description of a class, and the rules for its methods. It knows no servers.

Classes that programs can see, such as Replica and Proxy, are in the folder above, because pickles name their modules.
"""
