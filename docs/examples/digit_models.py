"""Two models for the parameter server, trained by stochastic gradient descent.

The data: 1,797 handwritten digits of 8 × 8 pixels, which scikit-learn ships. E. Alpaydin and C. Kaynak, Optical
Recognition of Handwritten Digits, UCI Machine Learning Repository, 1998; CC BY 4.0.
"""

from dataclasses import dataclass
from typing import Any

import numpy as np
lazy from sklearn.datasets import load_digits  # slow to import, and worker processes do not need it

Array = Any
BATCH, PIXELS = 64, 64


@dataclass
class Regression:
    """Multinomial logistic regression: a row of ten weights for each pixel, and one for the bias."""

    inputs: Array
    labels: Array
    name = "logistic regression"
    shape, block, rate, target = (PIXELS + 1, 10), 130, 0.3, 0.37

    def rows(self, images: Array) -> Array:
        """Return the rows that a batch needs: those of pixels that are not blank in all its images."""
        return np.flatnonzero(self.inputs[images].any(axis=0))

    def step(self, images: Array, weights: Array) -> Array:
        """Return what to add to these rows."""
        inputs = self.inputs[images][:, self.rows(images)]
        errors = softmax(inputs @ weights) - np.eye(10)[self.labels[images]]
        return -self.rate * inputs.T @ errors / len(images)

    def loss(self, weights: Array) -> float:
        """Return the mean cross-entropy over all images."""
        return float(-np.log(softmax(self.inputs @ weights)[np.arange(len(self.labels)), self.labels]).mean())


@dataclass
class Factorisation:
    """The matrix of images × pixels as a product of rank 8: a row for each pixel, then one for each image.

    Parameters begin as zeros, where this gradient vanishes. So they are the distance from a random `origin`.
    """

    pixels: Array
    origin: Array
    name = "matrix factorisation"
    shape, block, rate, target = (PIXELS + 1797, 8), 256, 0.1, 0.24

    def rows(self, images: Array) -> Array:
        return np.concatenate([np.arange(PIXELS), PIXELS + images])

    def step(self, images: Array, values: Array) -> Array:
        of_pixels, of_images = np.split(self.origin[self.rows(images)] + values, [PIXELS])
        errors = of_images @ of_pixels.T - self.pixels[images]
        return -self.rate * np.vstack([errors.T @ of_images / len(images), errors @ of_pixels / 2])

    def loss(self, values: Array) -> float:
        """Return the root of the mean squared error over all pixels."""
        of_pixels, of_images = np.split(self.origin + values, [PIXELS])
        return float(np.sqrt(np.mean((of_images @ of_pixels.T - self.pixels) ** 2)))


Model = Regression | Factorisation


def load() -> tuple[Regression, Factorisation]:
    pixels, labels = load_digits(return_X_y=True)
    pixels = pixels / 16
    origin = np.random.default_rng(0).normal(0, 0.2, Factorisation.shape)
    return Regression(np.column_stack([pixels, np.ones(len(pixels))]), labels), Factorisation(pixels, origin)


def batch_of(worker: int, workers: int, iteration: int) -> Array:
    """Return the images of an iteration: each worker cycles through its own share."""
    share = np.array_split(np.arange(1797), workers)[worker]
    return share[(iteration * BATCH + np.arange(min(BATCH, len(share)))) % len(share)]


def train_alone(model: Model, workers: int, iterations: int) -> Array:
    """Return the parameters that sequential consistency must give, computed in one process."""
    values = np.zeros(model.shape)
    for iteration in range(iterations):
        before = values.copy()
        for worker in range(workers):
            images = batch_of(worker, workers, iteration)
            rows = model.rows(images)
            values[rows] += model.step(images, before[rows])
    return values


def softmax(scores: Array) -> Array:
    powers = np.exp(scores - scores.max(axis=1, keepdims=True))
    return powers / powers.sum(axis=1, keepdims=True)
