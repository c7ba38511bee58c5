"""The tables of a replica, above ``_values`` and below ``_classes`` (design/python.md#tables)."""
