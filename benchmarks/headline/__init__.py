"""What are the figures of this release, in one run?"""
