"""The entry of INSTALLED_APPS, through which Django finds the command `kvstore_worker`."""

from django.apps import AppConfig


class KvstoreConfig(AppConfig):  # type: ignore[misc]  # Django has no annotations
    name = "kvstore.integrations.django"
    label = "kvstore"  # it would be "django"
