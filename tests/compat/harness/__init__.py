"""What the tests in tests/compat share: servers, clusters, hosts, certificates and clients."""
