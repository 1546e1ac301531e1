"""Takeovers, switchovers, drains and network faults between servers."""
