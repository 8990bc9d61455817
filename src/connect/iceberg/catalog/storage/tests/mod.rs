mod azurite;
