"""Sends the same requests to our broker and to RocketMQ's, in forms that other clients might use, and compares the outcomes.

A scenario (`scenarios`) prepares a broker, sends one request under test, and observes its result and its effects. `variations`
rewrites that request, `session` sends it, `comparison` judges the outcomes, and `reasons` lists the intended differences.
"""
