"""The declarations of oarlock.h, and helpers for calling its functions. No other module imports ctypes."""
