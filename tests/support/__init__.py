"""Code that test files share: fake and stepped clusters, models, random runs and sample data.

The folders are named after the part of the product that their modules drive. No test file imports another.
"""
