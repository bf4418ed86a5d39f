"""Check how results name their processor."""

import unittest

from machine import describe_processor

X86 = """processor\t: 0
cpu family\t: 25
model\t\t: 1
model name\t: AMD EPYC
flags\t\t: fpu pclmulqdq aes avx avx2 sha_ni vaes vpclmulqdq

processor\t: 1
model\t\t: 2
"""


class ProcessorTest(unittest.TestCase):
    def test_names_the_model_and_the_extensions_that_are_present(self) -> None:
        expected = "AMD EPYC, family 25, model 1; aes, vaes, pclmulqdq, vpclmulqdq, avx2, sha_ni"
        self.assertEqual(describe_processor(X86), expected)

    def test_reads_the_features_of_arm(self) -> None:
        description = describe_processor("processor\t: 0\nFeatures\t: fp asimd aes pmull sha1 sha2\n")
        self.assertTrue(description.endswith("; aes, pmull, sha2"), description)
