"""Company login against a real OpenLDAP and a fake OpenID Connect provider, on servers with fake drivers."""

import pytest

pytestmark = [pytest.mark.external, pytest.mark.xdist_group("login")]
