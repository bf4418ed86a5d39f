"""The parts of networks.py: an emulated link, the systems that cross it, and what is measured."""
