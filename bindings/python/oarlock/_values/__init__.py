"""Types and their values: how they are described, converted, stored and hashed. It knows no methods and no servers."""
