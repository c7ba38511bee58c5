"""Finds mistakes in a replicated class and in its calls (design/python.md#common-mistakes).

A finding can warn, refuse a start or a call, or delay an activation. No schema, result, hash or snapshot depends on this
folder, so a change here needs no new level.
"""
