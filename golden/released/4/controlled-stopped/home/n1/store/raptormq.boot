stopped 1798715457643                                          
