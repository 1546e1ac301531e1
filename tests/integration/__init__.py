"""Tests of several components together, in folders by subject. `harness` has their shared code."""
