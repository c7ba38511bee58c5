"""The code behind ``oarlock.testing``. No server or client imports it.

The reports of checks are in the folder above, because pickles name their module.
"""
